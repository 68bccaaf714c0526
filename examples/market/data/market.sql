SET NAMES utf8mb4;

CREATE TABLE `shops` (
  `id` int(11) NOT NULL AUTO_INCREMENT,
  `name` varchar(100) NOT NULL,
  `category` varchar(40) NOT NULL,
  `description` varchar(255) NOT NULL,
  `address` varchar(100) NOT NULL,
  `email` varchar(100) NOT NULL,
  `colour` char(7) NOT NULL,
  PRIMARY KEY (`id`)
) ENGINE=MyISAM DEFAULT CHARSET=utf8mb4;

INSERT INTO `shops` VALUES
(1, 'Corner Bakery · Φούρνος', 'Food', 'Bread and sesame rings, from six in the morning.', '1 Example Street', 'bakery@example.org', '#c8742b'),
(2, 'Harbour Books', 'Books', 'New and second-hand books in four languages.', '12 Example Street', 'books@example.org', '#2f6690'),
(3, 'Olive and Thyme', 'Food', 'Oil, olives and herbs from nearby farms.', '3 Sample Square', 'olives@example.org', '#5b7f3a'),
(4, 'Spoke and Chain', 'Repairs', 'Bicycles repaired while you wait.', '40 Sample Road', 'bicycles@example.org', '#b23a48'),
(5, 'The Clay Room', 'Crafts', 'Handmade pottery, and classes on Saturdays.', '7 Sample Lane', 'pottery@example.org', '#7a5195'),
(6, 'Upper Town Flowers', 'Garden', 'Cut flowers, and plants for balconies.', '22 Example Hill', 'flowers@example.org', '#1b8a80');

CREATE TABLE `offers` (
  `id` int(11) NOT NULL AUTO_INCREMENT,
  `shop_id` int(11) NOT NULL,
  `title` varchar(100) NOT NULL,
  `price` decimal(8,2) NOT NULL,
  PRIMARY KEY (`id`),
  KEY `shop_id` (`shop_id`)
) ENGINE=MyISAM DEFAULT CHARSET=utf8mb4;

INSERT INTO `offers` VALUES
(1, 1, 'Five sesame rings', 2.50), (2, 1, 'Sourdough loaf', 3.20),
(3, 2, 'Three paperbacks', 12.00), (4, 2, 'Walking map', 4.50),
(5, 3, 'Olive oil, 1 l', 9.80), (6, 3, 'Mountain tea', 2.90),
(7, 4, 'Spring check', 19.00), (8, 4, 'New inner tube', 7.00),
(9, 5, 'Two cups', 16.00), (10, 5, 'Trial class', 15.00),
(11, 6, 'Basil in a pot', 2.00), (12, 6, 'Bouquet of the week', 11.00);

CREATE TABLE `reviews` (
  `id` int(11) NOT NULL AUTO_INCREMENT,
  `shop_id` int(11) NOT NULL,
  `rating` tinyint(4) NOT NULL,
  `text` varchar(500) NOT NULL,
  `photo` varchar(40) NOT NULL,
  `created` datetime NOT NULL,
  PRIMARY KEY (`id`),
  KEY `shop_id` (`shop_id`)
) ENGINE=MyISAM DEFAULT CHARSET=utf8mb4;

INSERT INTO `reviews` VALUES
(1, 1, 5, 'Still warm at eight.', '', '2026-03-02 08:15:00'),
(2, 2, 4, 'They found the book that I was looking for.', '', '2026-03-04 17:40:00'),
(3, 3, 5, 'You can taste before you buy.', '', '2026-03-07 11:05:00'),
(4, 4, 4, 'A flat tyre took ten minutes.', '', '2026-03-09 09:30:00'),
(5, 5, 5, 'A patient teacher.', '', '2026-03-14 13:00:00'),
(6, 6, 3, 'Good plants, long queue.', '', '2026-03-21 10:20:00');
