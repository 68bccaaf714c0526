// The browser setup: English, then Portuguese, Spanish and Greek.
import type { Texts } from ".";

export const texts = {
  "Set up this server": ["Configurar este servidor", "Configurar este servidor", "Ρύθμιση του διακομιστή"],
  "Code on the server's screen": [
    "Código no ecrã do servidor",
    "Código en la pantalla del servidor",
    "Κωδικός στην οθόνη του διακομιστή",
  ],
  Continue: ["Continuar", "Continuar", "Συνέχεια"],
  "Create a city": ["Criar uma cidade", "Crear una ciudad", "Δημιουργία πόλης"],
  "Join a city": ["Aderir a uma cidade", "Unirse a una ciudad", "Ένταξη σε πόλη"],
  "Restore a city": ["Restaurar uma cidade", "Restaurar una ciudad", "Επαναφορά πόλης"],
  "Restore the databases' latest rows": [
    "Restaurar as linhas mais recentes das bases de dados",
    "Restaurar las filas más recientes de las bases de datos",
    "Επαναφορά των πιο πρόσφατων γραμμών των βάσεων δεδομένων",
  ],
  "They may lack their files. Otherwise databases return to the last backup of their application's files.": [
    "Podem não ter os seus ficheiros. Caso contrário, as bases de dados voltam à última cópia dos ficheiros da sua aplicação.",
    "Pueden faltarles sus archivos. De lo contrario, las bases de datos vuelven a la última copia de los archivos de su aplicación.",
    "Μπορεί να λείπουν τα αρχεία τους. Διαφορετικά οι βάσεις δεδομένων επιστρέφουν στο τελευταίο αντίγραφο των αρχείων της εφαρμογής τους.",
  ],
  "Write the recovery code on paper, and store it away from the servers. A lost city cannot be restored without it.": [
    "Escreva o código de recuperação em papel e guarde-o longe dos servidores. Sem ele não é possível restaurar uma cidade perdida.",
    "Anote el código de recuperación en papel y guárdelo lejos de los servidores. Sin él no se puede restaurar una ciudad perdida.",
    "Γράψτε τον κωδικό ανάκτησης σε χαρτί και φυλάξτε τον μακριά από τους διακομιστές. Χωρίς αυτόν μια χαμένη πόλη δεν επαναφέρεται.",
  ],
  "Type the recovery code from your paper": [
    "Introduza o código de recuperação que anotou",
    "Escriba el código de recuperación que ha anotado",
    "Πληκτρολογήστε τον κωδικό ανάκτησης από το χαρτί",
  ],
  "Two letters, such as PT.": ["Duas letras, como PT.", "Dos letras, como ES.", "Δύο λατινικά γράμματα, όπως GR."],
  "Password of the user admin": [
    "Palavra-passe do utilizador admin",
    "Contraseña del usuario admin",
    "Κωδικός πρόσβασης του χρήστη admin",
  ],
  "Repeat the password": ["Repita a palavra-passe", "Repita la contraseña", "Επαναλάβετε τον κωδικό πρόσβασης"],
  "The passwords differ.": [
    "As palavras-passe são diferentes.",
    "Las contraseñas no coinciden.",
    "Οι κωδικοί πρόσβασης διαφέρουν.",
  ],
  "In the city's console, choose Servers, then Add a server. Paste the whole command here.": [
    "Na consola da cidade, escolha Servidores e Adicionar um servidor. Cole aqui o comando completo.",
    "En la consola de la ciudad, elija Servidores y Añadir un servidor. Pegue aquí el comando completo.",
    "Στην κονσόλα της πόλης επιλέξτε Διακομιστές και Προσθήκη διακομιστή. Επικολλήστε εδώ όλη την εντολή.",
  ],
  "Join command": ["Comando de adesão", "Comando de unión", "Εντολή ένταξης"],
  "Join command for the next server": [
    "Comando de adesão para o próximo servidor",
    "Comando de unión para el siguiente servidor",
    "Εντολή ένταξης για τον επόμενο διακομιστή",
  ],
  "If all servers of a city are lost, this restores it from its backup target.": [
    "Se uma cidade perdeu todos os servidores, é restaurada a partir do seu destino de cópias.",
    "Si una ciudad ha perdido todos sus servidores, se restaura desde su destino de copias.",
    "Αν χάθηκαν όλοι οι διακομιστές μιας πόλης, επαναφέρεται από τον προορισμό αντιγράφων της.",
  ],
  "Rehearsal: the original city still runs": [
    "Ensaio: a cidade original ainda funciona",
    "Ensayo: la ciudad original sigue funcionando",
    "Δοκιμή: η αρχική πόλη λειτουργεί ακόμη",
  ],
  "The copy writes no backups, but its services run. Keep it off the original's networks.": [
    "A cidade de ensaio não faz cópias, mas os seus serviços funcionam. Mantenha-a fora das redes da original.",
    "La ciudad de ensayo no hace copias, pero sus servicios funcionan. Manténgala fuera de las redes de la original.",
    "Η δοκιμαστική πόλη δεν γράφει αντίγραφα, αλλά οι υπηρεσίες της λειτουργούν. Κρατήστε την εκτός των δικτύων της αρχικής.",
  ],
  "If several cities have used the target: the id of the one to restore": [
    "Se várias cidades usaram o destino: o id da que quer restaurar",
    "Si varias ciudades han usado el destino: el id de la que quiere restaurar",
    "Αν πολλές πόλεις χρησιμοποίησαν τον προορισμό: το id αυτής που θα επαναφερθεί",
  ],
  "After a break-in: ignore what was stored after": [
    "Após uma intrusão: ignorar o que foi guardado depois de",
    "Tras una intrusión: ignorar lo guardado después de",
    "Μετά από εισβολή: να αγνοηθεί ό,τι αποθηκεύτηκε μετά τις",
  ],
  "Name of this server": ["Nome deste servidor", "Nombre de este servidor", "Όνομα του διακομιστή"],
  "The setup was interrupted. Type the code from the server's screen again.": [
    "A configuração foi interrompida. Volte a introduzir o código do ecrã do servidor.",
    "La configuración se ha interrumpido. Vuelva a escribir el código de la pantalla del servidor.",
    "Η ρύθμιση διακόπηκε. Πληκτρολογήστε ξανά τον κωδικό από την οθόνη του διακομιστή.",
  ],
  "Another browser is setting up this server.": [
    "Outro navegador está a configurar este servidor.",
    "Otro navegador está configurando este servidor.",
    "Άλλο πρόγραμμα περιήγησης ρυθμίζει τον διακομιστή.",
  ],
  "This server does not answer. If its screen has changed, open the URL that it shows.": [
    "Este servidor não responde. Se o seu ecrã mudou, abra o URL que mostra.",
    "Este servidor no responde. Si su pantalla ha cambiado, abra la URL que muestra.",
    "Ο διακομιστής δεν απαντά. Αν άλλαξε η οθόνη του, ανοίξτε το URL που δείχνει.",
  ],
  "This server is in a city already. Its screen shows the URL of the console.": [
    "Este servidor já pertence a uma cidade. O seu ecrã mostra o URL da consola.",
    "Este servidor ya pertenece a una ciudad. Su pantalla muestra la URL de la consola.",
    "Ο διακομιστής ανήκει ήδη σε πόλη. Η οθόνη του δείχνει το URL της κονσόλας.",
  ],
  "{name} is now a server of {city}.": [
    "{name} é agora um servidor de {city}.",
    "{name} es ahora un servidor de {city}.",
    "Ο {name} είναι πλέον διακομιστής της πόλης {city}.",
  ],
  "Users, passwords and settings are those of {time}.": [
    "Os utilizadores, as palavras-passe e as definições são os de {time}.",
    "Los usuarios, las contraseñas y los ajustes son los de {time}.",
    "Οι χρήστες, οι κωδικοί και οι ρυθμίσεις είναι όπως στις {time}.",
  ],
  "The recovery of the data has started. Follow it in the console.": [
    "A recuperação dos dados começou. Acompanhe-a na consola.",
    "La recuperación de los datos ha comenzado. Sígala en la consola.",
    "Η ανάκτηση των δεδομένων ξεκίνησε. Παρακολουθήστε την στην κονσόλα.",
  ],
  "Servers that must still join before the data is recovered: {count}.": [
    "Servidores que ainda têm de aderir antes da recuperação dos dados: {count}.",
    "Servidores que aún deben unirse antes de recuperar los datos: {count}.",
    "Διακομιστές που πρέπει ακόμη να ενταχθούν πριν από την ανάκτηση των δεδομένων: {count}.",
  ],
  "To start without them, as root": [
    "Para começar sem eles, como root",
    "Para empezar sin ellos, como root",
    "Για έναρξη χωρίς αυτούς, ως root",
  ],
  "The console has another certificate. If the browser warns, compare this fingerprint.": [
    "A consola tem outro certificado. Se o navegador avisar, compare esta impressão digital.",
    "La consola tiene otro certificado. Si el navegador avisa, compare esta huella digital.",
    "Η κονσόλα έχει άλλο πιστοποιητικό. Αν εμφανιστεί προειδοποίηση, συγκρίνετε αυτό το αποτύπωμα.",
  ],
} satisfies Texts;
