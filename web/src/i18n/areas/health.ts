// Health and servers: English, then Portuguese, Spanish and Greek.
import type { Texts } from ".";

export const texts = {
  "A server needs attention": [
    "Um servidor precisa de atenção",
    "Un servidor necesita atención",
    "Ένας διακομιστής χρειάζεται προσοχή",
  ],
  "Any mail that is still in its queue is lost.": [
    "O correio que ainda estiver na sua fila perde-se.",
    "El correo que siga en su cola se pierde.",
    "Όσα μηνύματα είναι ακόμη στην ουρά του χάνονται.",
  ],
  "Backups need attention": [
    "As cópias de segurança precisam de atenção",
    "Las copias de seguridad necesitan atención",
    "Τα αντίγραφα χρειάζονται προσοχή",
  ],
  "The network needs attention": [
    "A rede precisa de atenção",
    "La red necesita atención",
    "Το δίκτυο χρειάζεται προσοχή",
  ],
  "Security needs attention": [
    "A segurança precisa de atenção",
    "La seguridad necesita atención",
    "Η ασφάλεια χρειάζεται προσοχή",
  ],
  "Data protection needs attention": [
    "A proteção de dados precisa de atenção",
    "La protección de datos necesita atención",
    "Η προστασία δεδομένων χρειάζεται προσοχή",
  ],
  "Too few servers answer": [
    "Respondem poucos servidores",
    "Responden muy pocos servidores",
    "Απαντούν πολύ λίγοι διακομιστές",
  ],
  "In maintenance": ["Em manutenção", "En mantenimiento", "Σε συντήρηση"],
  Settings: ["Definições", "Ajustes", "Ρυθμίσεις"],
  "Affected now": ["Afetados agora", "Afectados ahora", "Επηρεάζονται τώρα"],
  "Moved, and working again": [
    "Mudaram de servidor e já funcionam",
    "Trasladados y funcionando",
    "Μεταφέρθηκαν και λειτουργούν",
  ],
  "{kind}, now on {server}": ["{kind}, agora em {server}", "{kind}, ahora en {server}", "{kind}, τώρα στον {server}"],
  "Open {name}": ["Abrir {name}", "Abrir {name}", "Άνοιγμα: {name}"],
  "Server {names} does not answer": [
    "O servidor {names} não responde",
    "El servidor {names} no responde",
    "Ο διακομιστής {names} δεν απαντά",
  ],
  "Servers {names} do not answer": [
    "Os servidores {names} não respondem",
    "Los servidores {names} no responden",
    "Οι διακομιστές {names} δεν απαντούν",
  ],
  "Check the power and the cables first. A server rejoins by itself when it starts.": [
    "Verifique primeiro a alimentação e os cabos. Ao arrancar, um servidor volta sozinho à cidade.",
    "Revise primero la alimentación y los cables. Al arrancar, un servidor se reincorpora solo.",
    "Ελέγξτε πρώτα το ρεύμα και τα καλώδια. Ο διακομιστής επανεντάσσεται μόνος του όταν ξεκινήσει.",
  ],
  "Some data has fewer replicas meanwhile. Keep the other servers running.": [
    "Entretanto, alguns dados têm menos réplicas. Mantenha os outros servidores ligados.",
    "Mientras, algunos datos tienen menos réplicas. Mantenga encendidos los demás servidores.",
    "Στο μεταξύ κάποια δεδομένα έχουν λιγότερες ρέπλικες. Κρατήστε τους άλλους διακομιστές ενεργούς.",
  ],
  "Details and commands": ["Detalhes e comandos", "Detalles y órdenes", "Λεπτομέρειες και εντολές"],
  "The city's recovery code": [
    "Código de recuperação da cidade",
    "Código de recuperación de la ciudad",
    "Κωδικός ανάκτησης της πόλης",
  ],
  "This browser cannot compute recovery codes. Use a current version.": [
    "Este navegador não calcula códigos de recuperação. Use uma versão atual.",
    "Este navegador no calcula códigos de recuperación. Use una versión actual.",
    "Ο φυλλομετρητής δεν υπολογίζει κωδικούς ανάκτησης. Χρησιμοποιήστε νεότερη έκδοση.",
  ],
  "The code has a typing mistake.": [
    "O código tem um erro de digitação.",
    "El código tiene un error de escritura.",
    "Ο κωδικός έχει λάθος πληκτρολόγησης.",
  ],
  "Confirm the code": ["Confirmar o código", "Confirmar el código", "Επιβεβαίωση κωδικού"],
  "Type the code from your paper copy. It is checked in this browser, and is not sent.": [
    "Escreva o código que guardou em papel. É verificado neste navegador, e não é enviado.",
    "Escriba el código que guardó en papel. Se comprueba en este navegador y no se envía.",
    "Πληκτρολογήστε τον κωδικό από το χαρτί. Ελέγχεται στον φυλλομετρητή και δεν αποστέλλεται.",
  ],
  "This is a different recovery code.": [
    "Este é outro código de recuperação.",
    "Este es otro código de recuperación.",
    "Αυτός είναι άλλος κωδικός ανάκτησης.",
  ],
  "Backups continue with a new key and password, and the next run sends everything again. The old code still opens existing data, and new data gets new keys.":
    [
      "As cópias continuam com nova chave e nova palavra-passe, e a próxima execução envia tudo de novo. O código antigo continua a abrir os dados existentes, e os novos recebem novas chaves.",
      "Las copias continúan con una clave y una contraseña nuevas, y la próxima ejecución lo envía todo de nuevo. El código anterior sigue abriendo los datos existentes, y los nuevos reciben claves nuevas.",
      "Τα αντίγραφα συνεχίζονται με νέο κλειδί και νέο κωδικό πρόσβασης, και η επόμενη εκτέλεση στέλνει ξανά τα πάντα. Ο παλιός κωδικός ανοίγει ακόμη τα υπάρχοντα δεδομένα, και τα νέα παίρνουν νέα κλειδιά.",
    ],
  "Write the code on paper, store it away from the servers, and type it below. Older backups still need the old code.":
    [
      "Anote o código em papel, guarde-o longe dos servidores e escreva-o abaixo. As cópias antigas continuam a precisar do código antigo.",
      "Anote el código en papel, guárdelo lejos de los servidores y escríbalo abajo. Las copias antiguas siguen necesitando el código anterior.",
      "Γράψτε τον κωδικό σε χαρτί, φυλάξτε τον μακριά από τους διακομιστές και πληκτρολογήστε τον. Τα παλιά αντίγραφα θέλουν ακόμη τον παλιό κωδικό.",
    ],
  "New code": ["Novo código", "Código nuevo", "Νέος κωδικός"],
  "Create a new code": ["Criar um novo código", "Crear un código nuevo", "Δημιουργία νέου κωδικού"],
  "The new code applies as soon as enough servers are up. The checklist then shows it as done.": [
    "O novo código vale logo que haja servidores ativos suficientes. A lista mostra-o então como concluído.",
    "El código nuevo vale en cuanto haya suficientes servidores activos. La lista lo mostrará como hecho.",
    "Ο νέος κωδικός ισχύει μόλις λειτουργούν αρκετοί διακομιστές. Τότε το βήμα φαίνεται ολοκληρωμένο.",
  ],
  "Three servers": ["Três servidores", "Tres servidores", "Τρεις διακομιστές"],
  "Recovery code confirmed": [
    "Código de recuperação confirmado",
    "Código de recuperación confirmado",
    "Επιβεβαιωμένος κωδικός ανάκτησης",
  ],
  "If the servers are lost, only this code opens the backups.": [
    "Se os servidores se perderem, só este código abre as cópias.",
    "Si se pierden los servidores, solo este código abre las copias.",
    "Αν χαθούν οι διακομιστές, μόνο αυτός ο κωδικός ανοίγει τα αντίγραφα.",
  ],
  "Backup target": ["Destino de cópias", "Destino de copias", "Προορισμός αντιγράφων"],
  "Replicas do not survive a fire or an attack. Store backups outside the servers.": [
    "As réplicas não resistem a um incêndio ou ataque. Guarde cópias fora dos servidores.",
    "Las réplicas no resisten un incendio o un ataque. Guarde copias fuera de los servidores.",
    "Οι ρέπλικες δεν αντέχουν φωτιά ή επίθεση. Κρατήστε αντίγραφα εκτός των διακομιστών.",
  ],
  "Set up backups": ["Configurar cópias", "Configurar copias", "Ρύθμιση αντιγράφων"],
  "Alert address": ["Endereço de alertas", "Dirección de alertas", "Διεύθυνση ειδοποιήσεων"],
  "Set up alerts": ["Configurar alertas", "Configurar alertas", "Ρύθμιση ειδοποιήσεων"],
  Domain: ["Domínio", "Dominio", "Τομέας"],
  "Applications need a domain of yours, so that people can reach them.": [
    "As aplicações precisam de um domínio seu, para serem acessíveis.",
    "Las aplicaciones necesitan un dominio suyo para ser accesibles.",
    "Οι εφαρμογές χρειάζονται δικό σας τομέα για να είναι προσβάσιμες.",
  ],
  "Set the domain": ["Definir o domínio", "Fijar el dominio", "Ορισμός τομέα"],
  "Without it, your password alone opens the whole city.": [
    "Sem isto, basta a sua palavra-passe para abrir toda a cidade.",
    "Sin ello, basta su contraseña para abrir toda la ciudad.",
    "Αλλιώς αρκεί ο κωδικός σας για όλη την πόλη.",
  ],
  "Protect your login": ["Proteger a sua conta", "Proteger su cuenta", "Προστασία λογαριασμού"],
  "Make the city safe": ["Torne a cidade segura", "Ponga la ciudad a salvo", "Ασφαλίστε την πόλη"],
  "{count} of {total} done": [
    "{count} de {total} concluídos",
    "{count} de {total} hechos",
    "{count} από {total} έτοιμα",
  ],
  Done: ["Concluído", "Hecho", "Έτοιμο"],
  "To do": ["Por fazer", "Pendiente", "Εκκρεμεί"],
  "No service is running.": [
    "Nenhum serviço está em execução.",
    "No hay servicios en ejecución.",
    "Καμία υπηρεσία δεν εκτελείται.",
  ],
  "All services work.": [
    "Todos os serviços funcionam.",
    "Todos los servicios funcionan.",
    "Όλες οι υπηρεσίες λειτουργούν.",
  ],
  "Services that are down: {count} of {total}.": [
    "Serviços em baixo: {count} de {total}.",
    "Servicios caídos: {count} de {total}.",
    "Υπηρεσίες εκτός λειτουργίας: {count} από {total}.",
  ],
  "The present state of the services is unknown.": [
    "O estado atual dos serviços é desconhecido.",
    "Se desconoce el estado actual de los servicios.",
    "Η τρέχουσα κατάσταση των υπηρεσιών είναι άγνωστη.",
  ],
  "Some data is on one server only.": [
    "Alguns dados estão num só servidor.",
    "Algunos datos están en un solo servidor.",
    "Κάποια δεδομένα είναι σε έναν μόνο διακομιστή.",
  ],
  "Notes: {count}": ["Notas: {count}", "Notas: {count}", "Σημειώσεις: {count}"],
  "This value is not accepted.": ["Este valor não é aceite.", "Este valor no se acepta.", "Η τιμή δεν γίνεται δεκτή."],
  "Take no new workloads": ["Não aceitar novos serviços", "No aceptar servicios nuevos", "Διακοπή νέων αναθέσεων"],
  "No new workloads": ["Sem novos serviços", "Sin servicios nuevos", "Χωρίς νέες αναθέσεις"],
  "Start maintenance": ["Iniciar manutenção", "Iniciar mantenimiento", "Έναρξη συντήρησης"],
  Emptying: ["A esvaziar", "Vaciando", "Αδειάζει"],
  "All workloads have moved.": [
    "Todos os serviços mudaram de servidor.",
    "Todos los servicios se han trasladado.",
    "Όλες οι υπηρεσίες μεταφέρθηκαν.",
  ],
  "The server leaves the city for good. Start its maintenance first.": [
    "O servidor sai da cidade de vez. Inicie primeiro a manutenção.",
    "El servidor deja la ciudad para siempre. Inicie antes su mantenimiento.",
    "Ο διακομιστής αποχωρεί οριστικά. Ξεκινήστε πρώτα συντήρηση.",
  ],
  "If one more server fails, changes and failovers stop.": [
    "Se falhar mais um servidor, param as alterações e as recuperações.",
    "Si falla otro servidor, se detienen los cambios y los relevos.",
    "Αν χαθεί κι άλλος διακομιστής, σταματούν αλλαγές και μεταπτώσεις.",
  ],
  Coordinator: ["Coordenador", "Coordinador", "Συντονιστής"],
  "Standby coordinator": ["Coordenador suplente", "Coordinador suplente", "Αναπληρωτής συντονιστής"],
  "Workloads only": ["Só serviços", "Solo servicios", "Μόνο υπηρεσίες"],
  "Other servers have the data of all its volumes, databases and images.": [
    "Outros servidores têm os dados de todos os seus volumes, bases de dados e imagens.",
    "Otros servidores tienen los datos de todos sus volúmenes, bases de datos e imágenes.",
    "Άλλοι διακομιστές έχουν τα δεδομένα όλων των τόμων, βάσεων και εικόνων του.",
  ],
  "Restart the server": ["Reiniciar o servidor", "Reiniciar el servidor", "Επανεκκίνηση διακομιστή"],
  "The server stays in maintenance until you return it to service.": [
    "O servidor fica em manutenção até o repor em serviço.",
    "El servidor sigue en mantenimiento hasta que lo devuelva al servicio.",
    "Ο διακομιστής μένει σε συντήρηση ώσπου να τον επαναφέρετε.",
  ],
  "Every login of this user ends, and their API tokens are suspended.": [
    "Todas as sessões deste utilizador terminam, e os seus tokens de API são suspensos.",
    "Se cierran todas las sesiones de este usuario y se suspenden sus tokens de API.",
    "Όλες οι συνδέσεις του χρήστη λήγουν και τα διακριτικά API του αναστέλλονται.",
  ],
  "The owner's password was reset. Resume the token only if the owner made it.": [
    "A palavra-passe do titular foi reposta. Retome o token apenas se o titular o criou.",
    "Se restableció la contraseña del titular. Reanude el token solo si lo creó el titular.",
    "Έγινε επαναφορά του κωδικού του κατόχου. Επανενεργοποιήστε το διακριτικό μόνο αν το δημιούργησε ο κάτοχος.",
  ],
  Revoke: ["Revogar", "Revocar", "Ανάκληση"],
  "Unused join token": ["Token de adesão por usar", "Token de unión sin usar", "Αχρησιμοποίητο διακριτικό ένταξης"],
} satisfies Texts;
