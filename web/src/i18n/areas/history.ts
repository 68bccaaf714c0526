// Space, availability and monthly use: English, then Portuguese, Spanish and Greek.
import type { Texts } from ".";

export const texts = {
  "Used space": ["Espaço usado", "Espacio usado", "Χρησιμοποιούμενος χώρος"],
  "Growth per day": ["Crescimento por dia", "Crecimiento por día", "Αύξηση ανά ημέρα"],
  "Full on": ["Cheio em", "Lleno el", "Γεμίζει στις"],
  Full: ["Cheio", "Lleno", "Γεμάτο"],
  "Too early to say": ["Ainda é cedo para saber", "Aún es pronto para saberlo", "Είναι νωρίς για εκτίμηση"],
  "Not in sight": ["Sem data prevista", "Sin fecha prevista", "Δεν προβλέπεται"],
  "Grows by itself up to {size}": [
    "Cresce automaticamente até {size}",
    "Crece automáticamente hasta {size}",
    "Μεγαλώνει αυτόματα έως {size}",
  ],
  "Running out of space": ["A ficar sem espaço", "Se queda sin espacio", "Ο χώρος εξαντλείται"],
  "The file system needs a part of the share's size for itself.": [
    "O sistema de ficheiros ocupa uma parte do tamanho da partilha.",
    "El sistema de archivos ocupa una parte del tamaño del recurso compartido.",
    "Το σύστημα αρχείων καταλαμβάνει ένα μέρος του κοινόχρηστου χώρου.",
  ],
  "No snapshot has been taken.": [
    "Não foi criado nenhum instantâneo.",
    "No se ha creado ninguna instantánea.",
    "Δεν έχει ληφθεί κανένα στιγμιότυπο.",
  ],
  "Allocated is what replicas have reserved, of the part of a disk that they may use.": [
    "A capacidade atribuída é a que as réplicas reservaram, da parte do disco que podem usar.",
    "La capacidad asignada es la que las réplicas han reservado, de la parte del disco que pueden usar.",
    "Δεσμευμένη είναι η χωρητικότητα που έχουν κρατήσει τα αντίγραφα, από το μέρος του δίσκου που μπορούν να χρησιμοποιούν.",
  ],
  "What fills this server": ["O que ocupa este servidor", "Qué ocupa este servidor", "Τι γεμίζει αυτόν τον διακομιστή"],
  "Images and packages": ["Imagens e pacotes", "Imágenes y paquetes", "Εικόνες και πακέτα"],
  "Logs and history": ["Registos e histórico", "Registros e historial", "Αρχεία καταγραφής και ιστορικό"],
  "Other files of the platform": [
    "Outros ficheiros da plataforma",
    "Otros archivos de la plataforma",
    "Άλλα αρχεία της πλατφόρμας",
  ],
  "Outside the platform": ["Fora da plataforma", "Fuera de la plataforma", "Εκτός της πλατφόρμας"],
  Month: ["Mês", "Mes", "Μήνας"],
  Year: ["Ano", "Año", "Έτος"],
  Availability: ["Disponibilidade", "Disponibilidad", "Διαθεσιμότητα"],
  Outages: ["Interrupções", "Interrupciones", "Διακοπές λειτουργίας"],
  Duration: ["Duração", "Duración", "Διάρκεια"],
  "Not over yet": ["Ainda não terminou", "Aún no ha terminado", "Δεν έχει λήξει ακόμη"],
  "Planned pauses": ["Pausas planeadas", "Pausas planificadas", "Προγραμματισμένες παύσεις"],
  "Not observed": ["Sem observação", "Sin observación", "Χωρίς παρατήρηση"],
  "Show all months and outages": [
    "Mostrar todos os meses e interrupções",
    "Mostrar todos los meses e interrupciones",
    "Εμφάνιση όλων των μηνών και διακοπών",
  ],
  "No instance was running": [
    "Nenhuma instância estava em execução",
    "Ninguna instancia estaba en ejecución",
    "Δεν εκτελούνταν κανένα στιγμιότυπο",
  ],
  "The database refused its clients": [
    "A base de dados recusou os clientes",
    "La base de datos rechazó a sus clientes",
    "Η βάση δεδομένων απέρριπτε τους πελάτες της",
  ],
  "The share was full": [
    "A partilha estava cheia",
    "El recurso compartido estaba lleno",
    "Ο κοινόχρηστος χώρος ήταν γεμάτος",
  ],
  "The network blocked it": ["A rede bloqueou o acesso", "La red bloqueó el acceso", "Το δίκτυο εμπόδιζε την πρόσβαση"],
  "The certificate was not valid": [
    "O certificado não era válido",
    "El certificado no era válido",
    "Το πιστοποιητικό δεν ήταν έγκυρο",
  ],
  "Staff could not log in": [
    "Os funcionários não conseguiam iniciar sessão",
    "El personal no podía iniciar sesión",
    "Το προσωπικό δεν μπορούσε να συνδεθεί",
  ],
  "Requests failed": ["Os pedidos falharam", "Las solicitudes fallaron", "Τα αιτήματα αποτύγχαναν"],
  "Its database or share failed": [
    "A sua base de dados ou partilha falhou",
    "Falló su base de datos o su recurso compartido",
    "Απέτυχε η βάση δεδομένων ή ο κοινόχρηστος χώρος της",
  ],
  "A check failed": ["Uma verificação falhou", "Falló una comprobación", "Ένας έλεγχος απέτυχε"],
  "vCPUs outside the quota": ["vCPUs fora da quota", "vCPU fuera de la cuota", "vCPU εκτός ορίου"],
  "vCPUs of applications and databases outside the quota: {count}": [
    "vCPUs de aplicações e bases de dados fora da quota: {count}",
    "vCPU de aplicaciones y bases de datos fuera de la cuota: {count}",
    "vCPU εφαρμογών και βάσεων δεδομένων εκτός ορίου: {count}",
  ],
  "Other limits: {count}": ["Outros limites: {count}", "Otros límites: {count}", "Άλλα όρια: {count}"],
  "Use by month": ["Utilização por mês", "Uso por mes", "Χρήση ανά μήνα"],
  "Download as CSV": ["Transferir como CSV", "Descargar como CSV", "Λήψη ως CSV"],
  "Busy CPUs": ["CPUs ocupados", "CPU ocupadas", "CPU σε χρήση"],
  "Requests per day": ["Pedidos por dia", "Solicitudes por día", "Αιτήματα ανά ημέρα"],
  "Each figure is a mean over the recorded days. vCPUs are those within the quota. Memory and disk show what was used of what was allocated.":
    [
      "Cada valor é uma média dos dias registados. Os vCPUs são os que contam para a quota. A memória e o disco mostram o que foi usado do que estava atribuído.",
      "Cada cifra es una media de los días registrados. Las vCPU son las que cuentan para la cuota. La memoria y el disco muestran lo usado de lo asignado.",
      "Κάθε τιμή είναι μέσος όρος των καταγεγραμμένων ημερών. Οι vCPU είναι όσες προσμετρώνται στο όριο. Η μνήμη και ο δίσκος δείχνουν πόσο χρησιμοποιήθηκε από όσο είχε δεσμευτεί.",
    ],
} satisfies Texts;
